from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "0004_rename")]
    operations = [
        migrations.RemoveField("Customer", "fax"),
        migrations.RemoveField("Order", "coupon"),
        migrations.DeleteModel("Coupon"),
    ]
