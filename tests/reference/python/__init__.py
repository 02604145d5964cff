"""Generated Python programs, which must do the same as workflows and without their decorators."""
