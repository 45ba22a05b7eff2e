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
* What a step cannot reproduce exactly, it refuses with the file and the line.  Change
  such a line only if it then reads as well, and otherwise take its module off the list.
* The build is optional, because it adds a compiler to what a user must trust.  Its
  wheel stays out of `dist/`: it has kvdb's name and version, and pip would prefer it.

The wheel has the rewritten text too, to which tracebacks refer.  `OPT_LEVEL=0` shortens
the build for a trial, and `tests/compiled/__main__.py` checks the result.

These differences from plain Python remain:

* A wrong annotation raises `TypeError`.  An `int` becomes a `float` where that type is
  inferred, or comes from an alias.
* Compiled code ignores a patched function, method or constant of a compiled module, and
  a test cannot subclass a native class.
* Compiled calls do not count towards the recursion limit, so code that recurses on
  input must bound the depth itself.
* Compiled modules have no docstrings, and native objects no weak references.
* An attrs class is unequal to an object of another class without asking that object,
  and `attrs.fields` shows neither its types nor its defaults.
"""
