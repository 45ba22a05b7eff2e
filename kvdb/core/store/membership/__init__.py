"""
The replicated membership, the rules for changing it, and a new cluster's first state.
"""
