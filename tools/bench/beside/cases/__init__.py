"""All cases, in the order of their tables."""

from beside.cases import (
         aged,
         cold,
         everyday,
         features,
         floor,
         groups,
         history,
         importing,
         lite,
         masters,
         peers,
         scale,
         secured,
         tiered,
         zones,
)

CASES = [*everyday.CASES, *secured.CASES, *peers.CASES, *floor.CASES, *masters.CASES, *features.CASES, *groups.CASES,
         *scale.CASES, *lite.CASES, *tiered.CASES, *history.CASES, *importing.CASES, *cold.CASES, *aged.CASES,
         *zones.CASES]
