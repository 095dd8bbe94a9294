site_name: pyraft
site_description: A Raft consensus core for Python, in the shape of etcd's, without I/O.
docs_dir: docs
site_dir: build/site
strict: true
use_directory_urls: false  # so that links work when the site is opened from the disk
theme:
  name: material
  font: false  # the site loads nothing from the network
  features:
    - content.code.copy
    - navigation.footer
    - toc.follow
extra_css:
  - css/manual.css
plugins:
  - search
  - mkdocstrings:
      handlers:
        python:
          paths: [.]
          options:
            extensions: [tests/project/api_pages.py]  # hides members of particular classes
            filters: ["!^_", "!^(look|call_held|call_seconds|running_tasks|leading_tasks)$"]
            preload_modules: [raftpb]
            docstring_style: google
            docstring_section_style: list
            docstring_options:
              returns_multiple_items: false
              returns_named_value: false
            merge_init_into_class: true
            show_if_no_docstring: true
            inherited_members: true
            members_order: source
            show_source: false
            show_root_heading: true
            show_signature_annotations: true
            separate_signature: true
            line_length: 80
markdown_extensions:
  - tables
  - toc:
      permalink: true
  - pymdownx.highlight
  - pymdownx.superfences
validation:
  links:
    not_found: warn
    absolute_links: warn
    unrecognized_links: warn
    anchors: warn
nav:
  - Start:
      - Overview: index.md
      - Installing: install.md
      - Troubleshooting: troubleshooting.md
  - A service:
      - In FastAPI and Flask: guide/fastapi.md
      - Tables and transactions: tables.md
      - Keys, locks and jobs: service-parts.md
      - Nodes, clients and commands: service.md
      - Deploying: deploying.md
      - One secret: secret.md
  - The host:
      - Your first host: guide/first-service.md
      - Requests, reads and clients: host.md
      - Members and leaders: members.md
      - Logs and snapshots: logs.md
      - Large and durable state: guide/state.md
      - Threads and forks: threads.md
      - Slowness and overload: slowness.md
      - A network of your own: streams.md
  - The core:
      - Your own loop: guide/own-loop.md
      - The Ready contract: ready.md
      - Storage: storage.md
      - Transport: transport.md
      - Questions: questions.md
  - Operating:
      - The admin port: admin.md
      - Procedures: operating.md
      - Back up and restore: guide/backup.md
      - Metrics: metrics.md
      - Upgrading: upgrading.md
      - Converting directories of 0.1: converting.md
      - Files and values that you give: input.md
  - The stores:
      - raftexample: raftexample.md
      - Running the store: running-the-store.md
      - Operating the store: operating-the-store.md
      - shardkv: shardkv.md
      - Backups of shardkv: shardkv-backup.md
  - Testing:
      - Overview: testing.md
      - Traces: traces.md
      - The simulator: simulator.md
      - Simulated hosts: host-simulator.md
      - Laws: laws.md
      - Recordings: recording.md
      - The viewer: viewer.md
  - Coming from:
      - etcd's raft: guide/from-etcd.md
      - Differences from etcd: differences.md
      - Mixing with Go: interop.md
      - braft: guide/from-braft.md
      - JRaft: guide/from-jraft.md
      - floyd: guide/from-floyd.md
      - eraft: guide/from-eraft.md
  - How it is made:
      - Design: design.md
      - Decisions: decisions/index.md
      - Performance: performance.md
      - Protocols and stored formats: wire.md
      - Glossary: glossary.md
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
