from django.conf import settings
from django.db import models


class Category(models.Model):
    name = models.CharField(max_length=40)
    parent = models.ForeignKey("self", models.CASCADE, null=True)


class Tag(models.Model):
    name = models.CharField(max_length=60, unique=True)


class Product(models.Model):
    sku = models.CharField(max_length=20, unique=True)
    title = models.CharField(max_length=200, db_index=True)
    price = models.DecimalField(max_digits=10, decimal_places=2)
    stock = models.PositiveIntegerField(default=0)
    category = models.ForeignKey(Category, models.SET_NULL, null=True)
    tags = models.ManyToManyField(Tag)


class Customer(models.Model):
    user = models.OneToOneField(settings.AUTH_USER_MODEL, models.CASCADE, primary_key=True)
    city = models.CharField(max_length=40, default="")
    wishes = models.ManyToManyField(Product)


class Warehouse(models.Model):
    name = models.CharField(max_length=40)


class Order(models.Model):
    id = models.BigAutoField(primary_key=True)
    number = models.CharField(max_length=20, unique=True)
    customer = models.ForeignKey(Customer, models.CASCADE)
    placed = models.DateTimeField()
    warehouse = models.ForeignKey(Warehouse, models.PROTECT)
    details = models.JSONField(null=True)


class Line(models.Model):
    purchase = models.ForeignKey(Order, models.CASCADE)
    product = models.ForeignKey(Product, models.PROTECT)
    quantity = models.PositiveIntegerField()

    class Meta:
        unique_together = [("purchase", "product")]


class Review(models.Model):
    product = models.ForeignKey(Product, models.CASCADE)
    author = models.ForeignKey(settings.AUTH_USER_MODEL, models.SET_NULL, null=True)
    reply_to = models.ForeignKey("self", models.CASCADE, null=True)
    text = models.TextField()
