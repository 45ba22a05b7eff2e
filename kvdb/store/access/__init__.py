"""The replicated users and roles, and the command that changes them."""
