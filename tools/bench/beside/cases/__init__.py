"""All cases, in the order of their tables."""

from beside.cases import features, groups, masters, memory, peers, secured

CASES = [*secured.CASES, *peers.CASES, *masters.CASES, *features.CASES, *groups.CASES, *memory.CASES]
