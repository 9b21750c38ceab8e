"""Machines made out of this one, and the commands of the manual that run on them."""
