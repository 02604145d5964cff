"""The table that the tasks read."""

from django.db import models


class Sample(models.Model):
    """A row whose name is `sample-` and its primary key."""

    name = models.TextField()

    class Meta:
        """The benchmark creates this table with SQL."""

        db_table = "samples"

    def __str__(self) -> str:
        return str(self.name)


def read_name(pk: int) -> str:
    return str(Sample.objects.get(pk=pk).name)
