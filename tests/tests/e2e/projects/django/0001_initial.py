from django.db import migrations


class Migration(migrations.Migration):
    operations = [
        migrations.RunSQL("CREATE TABLE runs (kind text, name text, release integer)"),
        migrations.RunSQL("INSERT INTO runs VALUES ('migration', 'initial', 1)"),
    ]
