"""Words that are printed for pasting reach a command as they were."""

import subprocess

from kvdb.common.escaping import shell_word

WORDS = [b"", b"/a b", b"$(a);*", b"it's", b"http://[::1]:1", b"\\n\n'\xff\x1bc"]


def test_a_shell_reads_quoted_words_back():
    command = "printf '%s\\0' " + " ".join(map(shell_word, WORDS))
    assert command.isprintable()
    printed = subprocess.check_output(["bash", "-c", command])
    assert printed.split(b"\0")[:-1] == WORDS
