from django.contrib.postgres import operations
from django.db import migrations


class Migration(migrations.Migration):
    operations = (
        operations.TrigramExtension(),
        operations.CreateExtension("postgis"),
        migrations.RunSQL("CREATE VIEW names AS SELECT name FROM shop_order"),
        migrations.RunSQL("CREATE PROCEDURE one() AS $$ BEGIN END $$ LANGUAGE plpgsql"),
    )
