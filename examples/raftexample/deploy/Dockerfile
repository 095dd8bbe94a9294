# An image of the store. From the checkout: docker build -f examples/raftexample/deploy/Dockerfile -t raftexample:local .
FROM python:3.13 AS build

WORKDIR /source
COPY requirements.txt pyproject.toml setup.py c_passes.py pytest_pyraft.py MANIFEST.in README.md LICENSE ./
COPY raftpb raftpb
COPY pyraft pyraft
COPY rafttest rafttest
COPY examples examples
RUN python -m venv /opt/raftexample \
    && PYRAFT_COMPILE=1 /opt/raftexample/bin/pip install --constraint requirements.txt '.[examples,fast]'

FROM python:3.13-slim

RUN useradd --system --uid 10001 raftexample && install -d -o raftexample -m 700 /data /certs
COPY --from=build /opt/raftexample /opt/raftexample

USER 10001
ENV PATH=/opt/raftexample/bin:$PATH RAFTEXAMPLE_DATA_DIR=/data
EXPOSE 9021 9121
# Without a shell in between, so that SIGTERM reaches the node.
ENTRYPOINT ["raftexample"]
