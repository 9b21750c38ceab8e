"""Each feature through each interface: the parts of the case `features`."""
