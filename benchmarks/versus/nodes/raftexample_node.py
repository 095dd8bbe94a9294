"""A node of raftexample, with the example's own options; as a file, so that `sampler.py` can run it."""

import runpy

if __name__ == "__main__":
    # By its installed name: the build of release 0.4 has compiled parts of the example only there.
    runpy.run_module("pyraft.examples.raftexample", run_name="__main__", alter_sys=True)
