from django.core.validators import RegexValidator
from django.db import models


class Sample(models.Model):
    sequence = models.TextField(validators=[RegexValidator(r"\A[ACGT]+\Z", "Use only A, C, G and T.")])
    added_at = models.DateTimeField(auto_now_add=True)
    call_id = models.TextField(blank=True)  # The call of `analyze`, once it has started.
    gc_percent = models.FloatField(null=True, blank=True)

    def __str__(self) -> str:
        return f"sample {self.pk}"
