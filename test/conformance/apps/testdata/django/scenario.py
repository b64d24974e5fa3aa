"""Usage: scenario.py install|populate|serve|upgrade|use|test

See ../common.php for the environment and the rules for output.
"""
import io
import json
import os
import re
import subprocess
import sys
from datetime import datetime, timedelta

import django
from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.db import IntegrityError, OperationalError, connection, transaction
from django.db.migrations.loader import MigrationLoader
from django.db.models import Count, Exists, F, Max, OuterRef, Subquery, Sum
from django.test import Client

DEADLOCK = 1213


def show(label, value):
    print(f"{label}: {json.dumps(value, default=str, sort_keys=True)}", flush=True)


def manage(*args):
    out = io.StringIO()
    call_command(*args, stdout=out)
    for line in out.getvalue().splitlines():
        show(args[0], line)


def models(registry, names):
    return [registry.get_model("shop", name) for name in names.split()]


def first_release():
    """Returns the models as they are before the upgrade."""
    return MigrationLoader(None).project_state(("shop", "0001_initial")).apps


def install():
    for app in ("auth", "admin", "sessions"):
        manage("migrate", app)
    manage("migrate", "shop", "0001")


def place_order(release, number, n):
    Customer, Order, Line = models(release, "Customer Order Line")
    with transaction.atomic():
        customer = Customer.objects.select_for_update().get(user_id=2 + n % 8)
        order = Order.objects.create(number=number, customer=customer, coupon_id=1 if n % 3 else None,
                                     placed=datetime(2020, 1, 1) + timedelta(days=n * 11))
        Line.objects.bulk_create(Line(order=order, product_id=1 + (n + i * 5) % 16, quantity=1 + (n + i) % 4)
                                 for i in range(1 + n % 3))


def populate():
    release = first_release()
    Category, Tag, Coupon, Product, Customer, Comment = models(release, "Category Tag Coupon Product Customer Comment")
    get_user_model().objects.create_superuser("admin", password="secret")
    for i in range(8):
        user = get_user_model().objects.create_user(f"user{i}", password="secret")
        Customer.objects.create(user_id=user.id, city=[None, "Oslo", "Zürich"][i % 3])
    for i in range(6):
        Category.objects.create(name=f"Category {i}", parent_id=i // 2 or None)
    tags = [Tag.objects.create(name=name) for name in ("new", "sale", "café 🌴")]
    Coupon.objects.create(code="WELCOME")
    for i in range(20):
        product = Product.objects.create(sku=f"P{i}", name=f"Product {i}", price=i * 37 % 101, category_id=1 + i % 6)
        product.tags.set(tags[:i % 4])
        comment = None
        for j in range(i % 4):
            comment = Comment.objects.create(product=product, author_id=2 + (i + j) % 8, reply_to=comment, text=str(j))
    for n in range(30):
        place_order(release, f"A{n}", n)


def visit(release, n):
    """Logs in, orders, reads the order back with its parents, and logs out."""
    Order, Line = models(release, "Order Line")
    client = Client()
    steps = [
        lambda: client.login(username="admin", password="secret"),
        lambda: place_order(release, f"B{n}", n),
        lambda: list(Line.objects.filter(order__number=f"B{n}").order_by("product_id")
                     .values_list("order__customer__user__username", "product__name", "quantity")),
        Order.objects.count,
        lambda: client.get("/admin/auth/user/").status_code,
        client.logout,
    ]
    answer = [repeat_after_deadlock(step) for step in steps]
    connection.close()
    return answer


def repeat_after_deadlock(step):
    """A cutover can end a transaction with a deadlock error. Any other error fails the test."""
    for _ in range(4):
        try:
            return step()
        except OperationalError as e:
            if e.args[0] != DEADLOCK:
                raise
    return step()


def serve():
    release = first_release()
    for line in sys.stdin:
        show(f"request {int(line)}", visit(release, int(line)))


def show_schema():
    manage("inspectdb")
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names(cursor):
            show(f"columns of {table}", connection.introspection.get_table_description(cursor, table))
            constraints = connection.introspection.get_constraints(cursor, table)
            indexed = [c["columns"][:1] for c in constraints.values() if c["index"]]
            for name, c in sorted(constraints.items()):
                # A server renames or drops the index that it has generated for a foreign key when a
                # later key or index replaces it. It does not show which indexes those are, so SHARD BY
                # makes them permanent, as a dump does. Each key must still have an index.
                if c["foreign_key"]:
                    show(f"{table}.{name}", [c["columns"], c["foreign_key"], c["columns"] in indexed])
                elif "_fk" not in name:
                    show(f"{table}.{name}", c)


def upgrade():
    show_schema()
    manage("migrate")
    manage("makemigrations", "--check", "--dry-run")
    manage("migrate", "shop", "0003")  # a release is rolled back, and deployed again
    manage("migrate")
    show_schema()


def show_violations():
    """Django cascades by itself, so only raw statements show that the database enforces the keys."""
    for statement in (
        "INSERT INTO shop_line (purchase_id, product_id, quantity) VALUES (1, 999, 1)",
        "UPDATE shop_line SET purchase_id = 999 WHERE id = 1",
        "UPDATE shop_order SET warehouse_id = 999 WHERE id = 2",
        "UPDATE shop_review SET reply_to_id = 999 WHERE id = 2",
        "INSERT INTO shop_product_tags (product_id, tag_id) VALUES (1, 999)",
        "DELETE FROM shop_review WHERE id = 2",
        "DELETE FROM shop_warehouse",
        "DELETE FROM shop_tag WHERE id = 1",
        "UPDATE shop_product SET sku = 'p1' WHERE id = 4",
    ):
        try:
            with connection.cursor() as cursor:
                cursor.execute(statement)
        except IntegrityError as e:
            show(statement, [e.args[0], e.args[1].replace(f"`{os.environ['DB_NAME']}`.", "")])
        else:
            sys.exit(f"{statement} succeeded")


def show_reports():
    Category, Product, Customer, Order, Line, Review = models(apps, "Category Product Customer Order Line Review")
    last_order = Order.objects.filter(customer=OuterRef("pk")).order_by("-placed", "-number").values("number")[:1]
    for i, rows in enumerate([
        Line.objects.values("purchase__customer__city").annotate(total=Sum(F("quantity") * F("product__price")))
        .order_by("purchase__customer__city"),
        Product.objects.annotate(n=Count("tags", distinct=True), last=Max("review")).order_by("-n", "id")
        .values("sku", "n", "last")[2:12],
        Product.objects.filter(~Exists(Line.objects.filter(product=OuterRef("pk")))).order_by("sku").values("sku"),
        Product.objects.filter(tags__name__icontains="A").exclude(tags__name="café 🌴").distinct().order_by("title")
        .values("title", "category__parent__name"),
        Customer.objects.annotate(last=Subquery(last_order)).order_by("pk").values("user__username", "last"),
        Review.objects.filter(reply_to__reply_to__isnull=False).order_by("id")
        .values("id", "reply_to__author__username"),
        Order.objects.filter(details__gift=True).order_by("number").values("number", "warehouse__name"),
        Order.objects.dates("placed", "month")[:6],
        Category.objects.annotate(n=Count("product__line")).filter(n__gt=3).order_by("id").values("name", "n"),
    ]):
        show(f"report {i}", list(rows))


def show_pages():
    client = Client()
    show("login", client.post("/admin/login/", {"username": "admin", "password": "secret"}).status_code)
    form = {"sku": "P3", "title": "Edited", "price": "9.50", "stock": 3, "category": 2, "tags": [2]}
    show("edit", client.post("/admin/shop/product/4/change/", form).status_code)
    for path in ("auth/user/?q=user", "shop/order/", "shop/line/", "shop/review/", "shop/product/",
                 "shop/product/4/change/", "shop/review/2/change/", "shop/customer/3/delete/"):
        response = client.get(f"/admin/{path}")
        # Django lists choices and dependent rows in no particular order.
        texts = sorted(text.strip() for text in re.findall(r">([^<]+)<", response.content.decode()) if text.strip())
        show(path, [response.status_code, texts])
    client.logout()


def use():
    Category, Product, Customer, Order, Line = models(apps, "Category Product Customer Order Line")
    show_reports()
    order = Order.objects.create(number="C1", customer_id=4, warehouse_id=1, placed=datetime(2021, 1, 1),
                                 details={"gift": True})
    show("line", Line.objects.get_or_create(purchase=order, product_id=3, defaults={"quantity": 2})[0].id)
    show("move a line", Line.objects.filter(id=3).update(purchase=order))
    show("restock", Product.objects.filter(tags__name="sale").update(stock=F("stock") + 5))
    for product in (1, 2, 19):
        Customer.objects.get(pk=2).wishes.add(product)
    show_pages()
    show("delete user", get_user_model().objects.get(username="user3").delete())
    show("delete category", Category.objects.get(id=2).delete())
    show("delete product", Product.objects.get(id=19).delete())
    show_reports()
    show_violations()
    connection.check_constraints()
    volatile = {"password", "last_login", "date_joined", "action_time"}
    for model in apps.get_models(include_auto_created=True):
        # A login that was repeated after a deadlock leaves a session behind.
        if model._meta.app_label != "sessions":
            for row in model.objects.order_by("pk").values():
                show(model._meta.db_table, {name: value for name, value in row.items() if name not in volatile})


def test():
    result = subprocess.run([sys.executable, "-B", "manage.py", "test", "--noinput"], cwd=os.path.dirname(__file__),
                            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    if result.returncode != 0 or "Ran 3 tests" not in result.stdout:
        sys.exit(result.stdout)
    with connection.cursor() as cursor:
        cursor.execute("SHOW DATABASES LIKE %s", [f"test_{os.environ['DB_NAME']}"])
        show("scratch databases", cursor.fetchall())


os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
{phase.__name__: phase for phase in (install, populate, serve, upgrade, use, test)}[sys.argv[1]]()
