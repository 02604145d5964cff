"""A portal that keeps no state. The address of a job is the ID of its call, so any process can answer for it."""

import os
from http import HTTPStatus

from flask import Flask, abort, redirect, render_template, request, url_for
from genes import find_orfs

from warrener import Client, GatewayUnavailableError, NotFoundError, OverloadedError, TaskFailedError

app = Flask(__name__)
app.config["MAX_CONTENT_LENGTH"] = 30_000
client = Client()


@app.get("/")
def show_form():
    return render_template("form.html")


@app.post("/jobs")
def start_job():
    call = find_orfs.delay(request.form["name"], request.form["sequence"])  # It is stored when this returns.
    return redirect(url_for("show_job", call_id=call.id), HTTPStatus.SEE_OTHER)


@app.get("/jobs/<call_id>")
def show_job(call_id):
    try:
        call = client.get_call(call_id)
    except NotFoundError:
        abort(HTTPStatus.NOT_FOUND)
    if client.get_status(call.id).workflow != "genes-find_orfs":  # The server may have calls of other programs.
        abort(HTTPStatus.NOT_FOUND)
    if (state := call.state()) not in ("succeeded", "failed", "cancelled"):
        return render_template("job.html", state=state, is_pending=True)
    try:
        return render_template("job.html", state=state, result=call.result())
    except TaskFailedError as failure:
        # The cause is the function's own exception. There is none after a timeout or a cancellation.
        return render_template("job.html", state=state, error=str(failure.__cause__ or "It was stopped."))


@app.errorhandler(GatewayUnavailableError)
@app.errorhandler(OverloadedError)
def report_outage(_error):
    return "The service is unavailable. Try again in a minute.", HTTPStatus.SERVICE_UNAVAILABLE


@app.after_request
def name_process(response):
    response.headers["X-Process"] = os.getpid()
    return response
