from django.db import migrations, models


def add_warehouse(apps, schema_editor):
    apps.get_model("shop", "Warehouse").objects.create(id=1, name="Main")


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [
        migrations.CreateModel("Warehouse", [
            ("id", models.AutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
            ("name", models.CharField(max_length=40)),
        ]),
        migrations.RunPython(add_warehouse, migrations.RunPython.noop),
        migrations.AddField("Order", "warehouse", models.ForeignKey("shop.Warehouse", models.PROTECT, default=1),
                            preserve_default=False),
        migrations.AddField("Order", "details", models.JSONField(null=True)),
        migrations.AddField("Product", "stock", models.PositiveIntegerField(default=0)),
        migrations.AddField("Customer", "wishes", models.ManyToManyField("shop.Product")),
        migrations.AlterUniqueTogether("Line", {("order", "product")}),
    ]
