from django.db import migrations


class Migration(migrations.Migration):
    # Without a transaction, an interrupted or concurrent attempt also leaves its row.
    atomic = False
    dependencies = [("shop", "0001_initial")]
    operations = [
        migrations.RunSQL("INSERT INTO runs VALUES ('migration', 'note', 2)"),
        migrations.RunSQL("ALTER TABLE runs ADD note text"),
    ]
