"""Checks that nobody reaches another device or tenant of the broker that docs/build-a-product.md has set up."""
