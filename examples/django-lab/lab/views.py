from http import HTTPStatus

from django.core.exceptions import ValidationError
from django.db import transaction
from django.http import HttpRequest, HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect
from django.views.decorators.http import require_GET, require_POST

from lab.models import Sample
from lab.tasks import analyze, find_common_words
from warrener import Client

client = Client()


@require_POST
@transaction.atomic
def add_sample(request: HttpRequest) -> HttpResponse:
    sample = Sample(sequence=request.POST.get("sequence", ""))
    try:
        sample.full_clean()
    except ValidationError as error:
        return JsonResponse(error.message_dict, status=HTTPStatus.BAD_REQUEST)
    sample.save()
    analyze.delay_on_commit(sample.pk)
    return redirect("sample", sample.pk)


@require_GET
def show_sample(_request: HttpRequest, pk: int) -> HttpResponse:
    sample = get_object_or_404(Sample, pk=pk)
    if sample.gc_percent is not None:  # The row outlives Warrener's record of the call.
        return JsonResponse({"id": pk, "gc_percent": sample.gc_percent})
    if not sample.call_id:
        return JsonResponse({"id": pk, "state": "waiting", "progress": None})
    call = client.get_call(sample.call_id)
    return JsonResponse({"id": pk, "state": call.state(), "progress": call.progress()})


@require_POST
def make_report(_request: HttpRequest) -> HttpResponse:
    run = find_common_words.delay()
    return JsonResponse(run.result(timeout=60))  # For a slow workflow, return `run.id`, and let the browser poll.
