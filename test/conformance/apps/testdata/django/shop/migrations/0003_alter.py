from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0002_add")]
    operations = [
        migrations.AlterField("Tag", "name", models.CharField(max_length=60, unique=True)),
        migrations.AlterField("Product", "sku", models.CharField(max_length=20, unique=True)),
        migrations.AlterField("Product", "name", models.CharField(max_length=200, db_index=True)),
        migrations.AlterField("Product", "price", models.DecimalField(max_digits=10, decimal_places=2)),
        migrations.AlterField("Product", "category", models.ForeignKey("shop.Category", models.SET_NULL, null=True)),
        migrations.AlterField("Customer", "city", models.CharField(max_length=40, default="")),
        # This widens the sharding keys of orders and lines, and drops and adds the key between them.
        migrations.AlterField("Order", "id", models.BigAutoField(primary_key=True, serialize=False)),
    ]
