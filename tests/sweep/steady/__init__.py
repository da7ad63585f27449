"""The steady state: settings in combination, one thing that happens, and ten quiet minutes.

The other runs of the sweep have many faults and few tables, and excuse whatever a fault may
explain. These runs have any table and a single *situation*, and so excuse nothing:

1. `tables` draws a plugin's tables until every two values of two settings have met.
2. n1, n2 and n3 get a table and the tags that it selects. n4 gets only the table.
3. A situation of a `Subject` begins, and says which programs the manual allows to run.
4. After a time to react, no program, tag or problem may change for ten minutes. Unless the
   situation is a fault, no member may list a problem.
"""
