"""Logs that survive: where the groups of a host keep what Raft must not forget.

Read in this order: `interface` (the contract of a store), `transaction` (the rules that every store keeps), `memory`,
`sqlite` with `tables`, `segments`, `rocksdb` (the stores); `directory`, `watch`, `owner`, `records`, `pending`, `tail`
and `rocks_files` (what they share); `kinds` and `opening` (which of them a host gets), `writer` (a store beside an
event loop), `offline` and `migration` (what can be done with the directory of a stopped node).
"""
