"""The gateway service, which provides the REST API for submitting, inspecting and controlling runs."""
