"""Converts the values of a table between model classes and MessagePack. This is client code.

During a rolling deploy, a stored record can have fields that this version of the model does not know. Most modules here
preserve those unknown fields when the record is written back. Start with `codec` and `tracking`.
"""
