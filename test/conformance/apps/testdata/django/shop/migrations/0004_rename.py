from django.db import migrations


class Migration(migrations.Migration):
    dependencies = [("shop", "0003_alter")]
    operations = [
        migrations.RenameField("Product", "name", "title"),
        migrations.RenameField("Line", "order", "purchase"),  # a sharding key and a foreign key
        migrations.RenameModel("Comment", "Review"),  # refers to itself
    ]
