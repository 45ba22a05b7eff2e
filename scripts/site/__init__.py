"""
Builds the manual as a web site (`make docs`), from the Markdown that GitHub shows.

Sphinx reads the pages with MyST and renders them with the theme Furo.  Pagefind then
indexes the HTML for the search.

    conf           Sphinx's settings, and the hooks of the other modules
    builder        writes a README as the index of its folder
    navigation     makes the sidebar from the list of pages in docs/README.md
    linked_files   shows the files outside the manual to which a page links
    markup         marks up headings and tables for the search and for phones

Rule: the site loads nothing from other hosts.
"""
