"""raftexample's `Cluster`, with its real wire, against real nodes in virtual time.

This is `python -m tests.simulators.client`. One seed decides everything.

    invariants   what must hold, and what a search must reach
    ledger       what the store has applied, and when
    nodes        the nodes, and which of them serve which client
    programs     what users do with a client, and what they may rely on
    faults       what happens to nodes, clients and connections
    run          one seed from beginning to end
"""
