"""Steps that go on after they were stopped, as the beginning of a workflow's body in `orders`."""

PRELUDE = """
        def book(name, asks=False):
            from tests.durable import outside
            outside.hold(name)
            return "a part" if asks and context().is_cancelled else note(name)
        def fail(after):
            from tests.durable import outside
            outside.wait(after)
            return note("fail")
"""
