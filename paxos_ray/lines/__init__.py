"""Lines: connections between the processes of an island, and between them and clients.

A call by a line takes a tenth of the time of a call by Ray. A line is only opened with a key that
the called process has given out by Ray, or has left in the directory of its embedded island.
"""
