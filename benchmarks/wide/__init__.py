"""Times each feature through each interface that users call, at a usual size and at ten times that."""
