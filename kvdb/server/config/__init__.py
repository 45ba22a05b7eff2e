"""
The options of a member: their definitions, their sources, and their validation.  Begin
with `options`.

::

    options, settings            the table of options, and the validated result
    option_sources, config_file  flags, variables and the file
    option_parsers, option_help  values, and `--help`
    own_id, cluster_option       who this member is, and who the others are
    new_cluster                  the file with which it founds a cluster once
    listen_urls                  where it listens
    shared_options               those that should be equal on all members
"""
