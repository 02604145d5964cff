from django.urls import path
from lab import views

urlpatterns = [
    path("samples", views.add_sample),
    path("samples/<int:pk>", views.show_sample, name="sample"),
    path("report", views.make_report),
]
