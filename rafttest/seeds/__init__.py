"""What all simulators share: seeds, violations, shrinking, and running many seeds in parallel. Internal."""
