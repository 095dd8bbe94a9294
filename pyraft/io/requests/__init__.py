"""`Requests`, and its parts.

requests    the public class, which the loop and the callers use
pending     how a request waits, is submitted again, and ends
batching    how the writes of one turn of the event loop are collected, and later answered
writes      how those writes become an entry
reads       how the reads of one turn share a `read_index`
members     the replicated addresses, and which changes they allow
changes     how members are added and removed
leading     what only a leader does: promoting learners, and the hand-over
stored      the bytes in the log
"""
