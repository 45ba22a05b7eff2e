"""
Builds a wheel of kvdb whose hot modules are compiled by mypyc (`make compiled`).

::

    kvdb/ --copy--> attrs_classes --> traps --> mypyc, with compiler --> cc --> wheel

    modules.txt       the modules that are compiled
    hierarchy.py      finds the classes that cannot become native classes
    attrs_classes.py  writes out the methods that attrs would generate
    traps.py          rewrites or refuses the code that mypyc would run differently
    rewriting.py      applies both to each module, with the helpers in syntax.py
    compiler.py       runs mypyc, without two of its assumptions
    support.py        goes into the wheel, for the code that was rewritten
    __main__.py       runs all steps

Rules:

* The checkout is never changed, and neither is the generated C.
* What a step cannot reproduce exactly, it refuses with the file and the line.
"""
