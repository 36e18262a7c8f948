"""The operations of the store, by subject. `ActorStore` has them all."""
