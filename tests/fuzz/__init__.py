"""
Fuzz tests of the decoders of external bytes.

They attack the peer URL and the client port with arbitrary bytes, partial frames,
malformed URLs and headers, and messages that announce or decompress to a large length.
No such input may stop a member, or make it allocate memory for data that never came.

`targets` has the functions under test, `seeds` valid input to start from, and `corpus`
inputs that reached new code. `python -m tests.fuzz` searches for more; the tests replay
the corpus.
"""
