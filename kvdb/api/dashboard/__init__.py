"""The dashboard: a web page that every member serves at `/_/ui/`."""
