"""Single figures of other benchmarks, with earlier releases and with the checkout in one run."""
