"""
Access control: users, their secrets and roles.
"""
