"""
The dashboard: a web page that every member serves at `/_/ui/`.

::

    resource  serves the files
    static/   the page, its scripts and its styles
"""
