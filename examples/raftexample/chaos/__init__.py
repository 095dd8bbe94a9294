"""Chaos test: injects many kinds of faults under load and checks that no data is lost.

    raftexample chaos [--minutes 10 | --kills N] [--faults kill,partition,...] [--seed S] [--nodes 3]

Nodes are real processes on loopback, and clients read and write continuously. Nodes are killed, paused (so a deposed
leader wakes up), moved to other ports, and given full or slow disks. Links are cut or slowed. Members join, leave and
are replaced, several at once. Snapshot transfers are interrupted. All these faults overlap.

The run checks that acknowledged writes survive, reads and transactions are linearizable, retried adds count once,
watches miss nothing, the cluster serves soon after each fault, no node exits by itself, and all nodes end in the same
state. No lease may end early, each must take its keys along at one revision, and an abandoned one must end. Some
clients go through `Cluster`. A run of a minute or more also fails if a count of leases or transactions is zero. On
failure it prints the evidence, keeps the nodes' directories and logs, and exits 1.

    run                one run, from the command line to the exit code
    scene              state shared by all faults: cluster, network, reserved nodes
    processes          process and disk faults
    disks              slow disks
    links              the network between the nodes; partitions: its faults
    membership         membership changes
    snapshots          interrupted snapshot transfers
    judge              checks that the cluster serves whenever it has a quorum
    load               clients that write and read, and check each response
    bookkeeping        a counter that must add up, and a watched copy that must match
    rivals             clients that contend for keys, and the check of their history; calls: its model
    holders            clients that hold leases; tenancy: the rules for what they see
    background         the tasks of such clients
    cluster_processes  the nodes as processes
    template           starts nodes quickly
    timeline           a chart of the run
"""
