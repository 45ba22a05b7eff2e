"""
The options of a member: their definitions, their sources, and their validation.  Begin
with `options`.
"""
