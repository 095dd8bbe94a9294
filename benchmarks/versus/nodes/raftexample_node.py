"""A node of raftexample, with the example's own options; as a file, so that `sampler.py` can run it."""

import runpy

if __name__ == "__main__":
    runpy.run_module("pyraft.examples.raftexample", run_name="__main__", alter_sys=True)
