"""
Generates the parts of docs/reference/ whose facts are in the code.

A page calls a function of this package from a block of Cog, an HTML comment that
Markdown hides.  `make reference` rewrites the text between the block and its end
marker, and tests/test_pages.py fails if that would change a page.
"""
