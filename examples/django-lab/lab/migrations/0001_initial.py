from django.core.validators import RegexValidator
from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = (
        migrations.CreateModel(
            name="Sample",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("sequence", models.TextField(validators=[RegexValidator(r"\A[ACGT]+\Z", "Use only A, C, G and T.")])),
                ("added_at", models.DateTimeField(auto_now_add=True)),
                ("call_id", models.TextField(blank=True)),
                ("gc_percent", models.FloatField(blank=True, null=True)),
            ],
        ),
    )
