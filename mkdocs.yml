site_name: pyraft
site_description: A Raft consensus core for Python, in the shape of etcd's, without I/O.
docs_dir: docs
site_dir: build/site
strict: true
theme:
  name: readthedocs
  locale: en
  highlightjs: false
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            show_source: false
            show_root_heading: true
            show_signature_annotations: true
            separate_signature: true
            members_order: source
            docstring_style: null
            filters: ["!^_"]
markdown_extensions:
  - tables
  - fenced_code
validation:
  links:
    not_found: warn
    absolute_links: warn
    unrecognized_links: warn
    anchors: warn
nav:
  - Start: index.md
  - Installing: install.md
  - Guides:
      - A replicated service: service.md
      - Tables and transactions: tables.md
      - Keys, locks and jobs: service-parts.md
      - In FastAPI and Flask: guide/fastapi.md
      - Deploying a service: deploying.md
      - Your first service: guide/first-service.md
      - Your own loop: guide/own-loop.md
      - The host: host.md
      - Slow is not dead: slowness.md
      - Large and durable state: guide/state.md
      - Back up and restore: guide/backup.md
      - Operating a cluster: operating.md
      - One secret: secret.md
      - The admin port: admin.md
      - A network of your own: streams.md
      - The Ready contract: ready.md
      - Writing a Storage: storage.md
      - Writing a transport: transport.md
      - Files and values that you give: input.md
      - Questions: questions.md
      - From etcd's raft: guide/from-etcd.md
      - From braft: guide/from-braft.md
      - From JRaft: guide/from-jraft.md
      - From floyd: guide/from-floyd.md
      - From eraft: guide/from-eraft.md
      - raftexample: raftexample.md
      - Running the store: running-the-store.md
      - Operating the store: operating-the-store.md
      - Converting old directories: converting.md
      - shardkv: shardkv.md
      - Backups of shardkv: shardkv-backup.md
      - Recordings of real nodes: recording.md
      - Upgrading: upgrading.md
  - How it is made:
      - Design: design.md
      - What differs from etcd: differences.md
      - Mixing with Go: interop.md
      - The protocol between hosts: wire.md
      - Speed: performance.md
      - Tests: testing.md
      - Traces: traces.md
      - The simulator: simulator.md
      - Hosts by seed: host-simulator.md
      - Laws: laws.md
      - The viewer: viewer.md
      - Glossary: glossary.md
      - Decisions: decisions/index.md
  - API:
      - Public import paths: api/index.md
      - pyraft: api/pyraft.md
      - pyraft.aio: api/aio.md
      - pyraft.io: api/io.md
      - pyraft.host: api/host.md
      - pyraft.admin: api/admin.md
      - pyraft.service: api/service.md
      - Tools for commands and tests: api/tools.md
      - raftpb: api/raftpb.md
      - rafttest: api/rafttest.md
not_in_nav: |
  decisions/0*.md
