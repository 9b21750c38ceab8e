"""All cases, in the order of their tables."""

from beside.cases import ceiling, features, memory, modes, peers, secured, sustained

CASES = [*peers.CASES, *secured.CASES, *ceiling.CASES, *features.CASES, *memory.CASES, *modes.CASES, *sustained.CASES]
