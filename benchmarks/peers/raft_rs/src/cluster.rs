//! Proposals to the leader of n nodes, in batches, until every node has applied them.

use crate::bench::{payloads, Counts, Knobs, Shape, FIRST_INDEX, PAYLOADS};
use crate::nodes::{Nodes, LEADER};

pub struct Cluster {
    nodes: Nodes,
    pub batch: usize,
    waits_for_heartbeat: bool,
    payloads: Vec<Vec<u8>>,
    last_index: u64,
    last_payloads: usize,
}

impl Cluster {
    pub fn new(shape: &Shape) -> Cluster {
        let knobs =
            Knobs { batch_append: shape.flag("batch_append"), skip_bcast_commit: shape.flag("skip_bcast_commit") };
        let mut nodes = Nodes::new(shape.number("nodes"), shape.flag("wire"), shape.flag("check"), knobs);
        nodes.elect();
        if knobs.skip_bcast_commit {
            nodes.spread_commit();
        }
        Cluster {
            nodes,
            batch: shape.number("batch"),
            waits_for_heartbeat: knobs.skip_bcast_commit,
            payloads: payloads(PAYLOADS, shape.number("bytes")),
            last_index: FIRST_INDEX + 1, // the empty entry of the new leader
            last_payloads: 0,
        }
    }

    pub fn run(&mut self, operations: usize) {
        let nodes = &mut self.nodes;
        let mut left = operations;
        while left > 0 {
            for batch in self.payloads.chunks(self.batch) {
                let node = &mut nodes.members[LEADER].node;
                for payload in batch {
                    node.propose(Vec::new(), payload.clone()).expect("propose");
                }
                nodes.pump();
                nodes.compact();
                left -= batch.len();
                if left == 0 {
                    break;
                }
            }
        }
        if self.waits_for_heartbeat {
            nodes.spread_commit();
        }
        self.last_index += operations as u64;
        self.last_payloads = if operations % PAYLOADS == 0 { PAYLOADS } else { operations % PAYLOADS };
    }

    pub fn verify(&self) {
        self.nodes.verify(self.last_index, &self.payloads[..self.last_payloads]);
    }

    pub fn counts(&self) -> Counts {
        Counts { digest: self.nodes.digest(), ..self.nodes.counts }
    }
}
