from django.contrib.auth.models import User
from django.db import IntegrityError, connection, transaction
from django.test import TestCase, TransactionTestCase

from shop.models import Customer, Product, Review


class RolledBack(TestCase):
    """Django wraps each of these tests in a transaction with savepoints."""

    @classmethod
    def setUpTestData(cls):
        cls.product = Product.objects.create(sku="a", title="A", price=1)

    def test_orphan(self):
        with self.assertRaises(IntegrityError), transaction.atomic():
            Review.objects.create(product_id=self.product.id + 1)
        self.assertEqual(Product.objects.count(), 1)

    def test_admin(self):
        self.client.force_login(User.objects.create_superuser("admin"))
        self.assertContains(self.client.get("/admin/shop/product/"), "1 product")


class Flushed(TransactionTestCase):
    """Django empties all tables around each of these tests, with foreign_key_checks off."""

    reset_sequences = True

    def test_commit(self):
        customer = Customer.objects.create(user=User.objects.create_user("ann"))
        customer.wishes.add(Product.objects.create(sku="a", title="A", price=1))
        connection.close()
        self.assertEqual(list(customer.wishes.values_list("id", flat=True)), [1])
