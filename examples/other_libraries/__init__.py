"""The programs of docs/other-libraries.md. Each runs one node in memory, on a free port."""
