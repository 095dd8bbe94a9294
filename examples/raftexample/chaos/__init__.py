"""Faults of all kinds under load, until it is certain enough that nothing is lost.

    raftexample chaos [--minutes 10 | --kills N] [--faults kill,partition,...] [--seed S] [--nodes 3]

Real processes on loopback, clients that write and read without pause. Nodes are killed; paused, so that a leader wakes
up which has long been replaced; moved to other ports; stopped by a full disk, and held up by a slow one. Links between
them are cut and slow. Members join, leave, and are replaced, several at once. Snapshots are cut in the middle. All of
that goes on at the same time.

Checked: every write that was acknowledged is there; reads are linearizable; adds that are sent again count once;
watches miss nothing; the cluster serves soon after each fault; no node ends by itself, and all nodes end equal. Exits 1
with the evidence otherwise, and leaves the directories and logs of the nodes.

    scene        what all faults share: cluster, network, who is being worked on
    processes    faults of processes and disks
    disks        slow disks
    links        the network between the nodes; partitions: its faults
    membership   changes of the members
    snapshots    snapshots that are cut
    judge        the cluster has to serve whenever it can
    rivals       clients that fight over keys, and the judgement of what they saw
    template     starts nodes quickly
    timeline     the picture of the run
"""
