"""Objects of users' classes: deployment, calls, undo, timers and upgrades. Begin with
`deployed_object`.

The texts of errors here become replies, which sessions store, and a method can catch some of them
and keep them in its state. So they change only with a feature level.
"""
