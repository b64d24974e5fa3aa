from django.db import migrations, models


def table(model, **fields):
    key = models.AutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")
    return migrations.CreateModel(model, [("id", key), *fields.items()])


class Migration(migrations.Migration):
    dependencies = [("auth", "0012_alter_user_first_name_max_length")]
    operations = [
        table("Category", name=models.CharField(max_length=40),
              parent=models.ForeignKey("shop.Category", models.CASCADE, null=True)),
        table("Tag", name=models.CharField(max_length=20, unique=True)),
        table("Coupon", code=models.CharField(max_length=20)),
        table("Product", sku=models.CharField(max_length=20), name=models.CharField(max_length=50),
              price=models.DecimalField(max_digits=6, decimal_places=2),
              category=models.ForeignKey("shop.Category", models.CASCADE),
              tags=models.ManyToManyField("shop.Tag")),
        migrations.CreateModel("Customer", [
            ("user", models.OneToOneField("auth.User", models.CASCADE, primary_key=True, serialize=False)),
            ("city", models.CharField(max_length=40, null=True)),
            ("fax", models.CharField(max_length=20, default="")),
        ]),
        table("Order", number=models.CharField(max_length=20, unique=True),
              customer=models.ForeignKey("shop.Customer", models.CASCADE), placed=models.DateTimeField(),
              coupon=models.ForeignKey("shop.Coupon", models.SET_NULL, null=True)),
        table("Line", order=models.ForeignKey("shop.Order", models.CASCADE),
              product=models.ForeignKey("shop.Product", models.PROTECT), quantity=models.PositiveIntegerField()),
        table("Comment", product=models.ForeignKey("shop.Product", models.CASCADE),
              author=models.ForeignKey("auth.User", models.SET_NULL, null=True),
              reply_to=models.ForeignKey("shop.Comment", models.CASCADE, null=True), text=models.TextField()),
    ]
