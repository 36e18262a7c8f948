"""Open runs continue through an edit under Django's `runserver`."""

import pytest

from tests.embedding.owners import Programs
from tests.embedding.reloading import CART, check_edit

pytest.importorskip("django")

FILES = {
    "settings.py": """
        SECRET_KEY = "secret"
        DEBUG = True
        INSTALLED_APPS = ["shop"]
        ROOT_URLCONF = "shop.urls"
        WSGI_APPLICATION = "wsgi.application"
        DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
        """,
    "shop/__init__.py": "",
    "shop/models.py": """
        from django.db import models

        class Product(models.Model):
            name = models.TextField()
        """,
    "shop/carts.py": "from shop.models import Product\n"
    + CART.replace("item.name", "Product.objects.get_or_create(name=item.name)[0].name"),
    "shop/urls.py": """
        from shop.carts import Cart

        island = paxos_ray.embed("shop", storage="shop/state", timeout_s=120)
        carts = island.actors("carts", Cart, source=SOURCE)
        urlpatterns = []
        """,
    "wsgi.py": """
        from django.core.wsgi import get_wsgi_application
        from django.db import connection
        from shop import carts, urls

        with connection.cursor() as cursor:
            cursor.execute("create table if not exists shop_product (id integer primary key, name)")
        application = get_wsgi_application()
        carts.serve(urls.carts)
        """,
}


SHARED = "paxos_ray.Source(shared=['shop.models'])"


def write_project(programs, source):
    (programs.folder / "shop").mkdir()
    for name, text in FILES.items():
        programs.write(name, text.replace("SOURCE", source))


@pytest.mark.slow
@pytest.mark.parametrize("source", [SHARED, "True"])
def test_an_application_with_models_is_edited(tmp_path, source):
    with Programs(tmp_path) as programs:
        write_project(programs, source)
        programs.start("-m", "django", "runserver", "--settings=settings", "127.0.0.1:0")
        check_edit(programs, "shop/carts.py")


@pytest.mark.slow
def test_a_warning_names_the_modules_to_share(tmp_path):
    with Programs(tmp_path) as programs:
        write_project(programs, "None")
        assert programs.start("-m", "django", "check", "--settings=settings").wait() == 0
        assert f"Pass source={SHARED}" in programs.output
