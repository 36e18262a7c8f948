"""The settings of the tests, which must exist before the shop is imported."""

import os

os.environ["SHOP_API_KEY"] = "test-key"
os.environ["SHOP_DATABASE_URL"] = "sqlite://"
