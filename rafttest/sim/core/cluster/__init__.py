"""The core simulator's nodes, their disks and threads, and the network between them. Internal."""
