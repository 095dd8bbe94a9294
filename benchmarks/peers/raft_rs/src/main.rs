//! A harness for the `raft` crate: the same workload as benchmarks/workloads, on request. One JSON object a line, in and
//! out; benchmarks/worker.py describes them.

mod bench;
mod cluster;
mod nodes;

use std::io::{self, BufRead, Write};
use std::panic::{catch_unwind, AssertUnwindSafe};

use bench::{Clock, Shape};
use cluster::Cluster;
use serde_json::{json, Value};

fn main() {
    let mut prepared: Option<Cluster> = None;
    for line in io::stdin().lock().lines() {
        let line = line.expect("standard input");
        let answer = match catch_unwind(AssertUnwindSafe(|| serve(&line, &mut prepared))) {
            Ok(answer) => answer,
            Err(panic) => {
                prepared = None;
                let text = panic
                    .downcast_ref::<String>()
                    .map(String::as_str)
                    .or_else(|| panic.downcast_ref::<&str>().copied())
                    .unwrap_or("panic");
                json!({ "error": text })
            }
        };
        let mut output = io::stdout().lock();
        writeln!(output, "{answer}").and_then(|_| output.flush()).expect("standard output");
    }
}

fn serve(line: &str, prepared: &mut Option<Cluster>) -> Value {
    let request: Value = serde_json::from_str(line).expect("a request");
    match request["do"].as_str() {
        Some("prepare") => {
            let made = prepared.insert(Cluster::new(&Shape::new(&request["shape"])));
            made.verify();
            json!({ "granularity": made.batch })
        }
        Some("run") => {
            let operations = request["operations"].as_u64().expect("operations") as usize;
            run(prepared.as_mut().expect("nothing is prepared"), operations)
        }
        Some("drop") => {
            *prepared = None;
            json!({})
        }
        other => json!({ "error": format!("no such request: {other:?}") }),
    }
}

fn run(bench: &mut Cluster, operations: usize) -> Value {
    assert!(operations > 0 && operations % bench.batch == 0, "{operations} operations do not fit");
    let before = bench.counts();
    let started = Clock::now();
    bench.run(operations);
    let elapsed = Clock::now().minus(started);
    bench.verify();
    let after = bench.counts();
    json!({
        "nanoseconds": elapsed.wall,
        "cpu_nanoseconds": elapsed.cpu,
        "operations": operations,
        "messages": after.messages - before.messages,
        "readies": after.readies - before.readies,
        "wire_bytes": after.wire_bytes - before.wire_bytes,
        "digest": after.digest,
    })
}
