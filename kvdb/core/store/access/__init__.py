"""The replicated users and roles, the command that changes them, and permits."""
