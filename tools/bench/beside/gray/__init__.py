"""What `gray-failures` consists of: a group with faults, its producers, the rows and their figures."""
