"""The simulator of `pyraft.io`: its storage and its transport under seeded faults, with a model of each.

    options ─> run ─> machines ─> programs ─> Transport on the virtual network, SqliteStorage on real files
                └───> faults, trials        └─> checker, traffic, recorder

The programs only put load on `pyraft.io`; `rafttest.loop_sim` tests real ones. There are no real threads, and no
TLS. Each seed ends with a trial in the healthy group. The invariants hold if:

    acknowledged-writes   every member ends with every write that was acknowledged
    equal-states          all nodes have the same state and configuration at the same index, and skip no entry
    reopening             a storage opens and reads what was saved: at each restart, and from a copy after each write
                          that replaces entries
    votes, one-leader     no node forgets a vote that it has sent, and a term has one leader
    catch-up              within 40 s after the faults, while writes go on, every member answers a new write and a new
                          read; then a learner joins the idle group, and all states become equal
    linearizable-reads    a read sees every write that was acknowledged, and every state that was read, before it began
    bursts                with the default queues, every request of a trial's burst completes
    reaching              a follower that returns or moves in a trial hears from the leader within 3 s
    sent-bytes            in a trial, the bytes given to the transports and those on the wire are each at most one copy
                          of the proposed bytes per member, 16 more for each follower that returns or has a small queue,
                          and the overhead in `traffic.py`
    stored-bytes          a closed storage takes at most 2.2 times the entries that it was ever given, plus two
                          snapshots and 64 KiB
    replay                every segment of every recorded node replays without a difference
    no-exception          no call raises what the manual does not tell a program to expect
"""
