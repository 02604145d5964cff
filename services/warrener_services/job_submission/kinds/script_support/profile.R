# Gives an R script the `snakemake` object that Snakemake's documentation describes.
#
# R reads this file as the user's profile, and then runs the script as it always does. It may use only base R.

snakemake <- local({
  values <- source(file.path(dirname(Sys.getenv("R_PROFILE_USER")), "values.R"), local = TRUE)$value
  Sys.unsetenv("R_PROFILE_USER") # The script may start further R processes.
  script_dir <- dirname(file.path(getwd(), values$script))

  expand_patterns <- function(group) {
    matches <- lapply(group$paths, function(path) {
      if (!grepl("*", path, fixed = TRUE)) {
        return(path)
      }
      sort(Sys.glob(gsub("([][?\\\\])", "\\\\\\1", path)), method = "radix")
    })
    list(name = group$name, paths = unlist(matches))
  }

  # Each entry appears by its position, and then again by its name.
  build_files <- function(groups) {
    paths <- lapply(groups, function(group) group$paths)
    group_names <- vapply(groups, function(group) group$name, "")
    is_named <- nzchar(group_names)
    named <- if (any(is_named)) structure(paths[is_named], names = group_names[is_named])
    c(as.list(unlist(paths)), named)
  }

  build_values <- function(entries) {
    if (is.null(names(entries))) as.list(entries) else c(unname(entries), entries)
  }

  source_beside_script <- function(...) {
    previous_dir <- setwd(script_dir)
    on.exit(setwd(previous_dir))
    source(...)
  }

  library(methods)
  slots <- c(
    input = "list", output = "list", log = "list", params = "list", wildcards = "list", resources = "list",
    config = "list", threads = "numeric", rule = "character", scriptdir = "character", bench_iteration = "numeric",
    source = "function"
  )
  setClass("Snakemake", slots = slots, where = globalenv())
  object <- new(
    "Snakemake",
    input = build_files(lapply(values$input, expand_patterns)),
    output = build_files(values$output),
    log = build_files(values$log),
    params = build_values(values$params),
    wildcards = build_values(values$wildcards),
    resources = build_values(c(values$resources, tmpdir = dirname(tempdir()))),
    config = as.list(values$config),
    threads = as.numeric(values$threads),
    rule = values$rule,
    scriptdir = script_dir,
    bench_iteration = NA_real_,
    source = source_beside_script
  )
  if (identical(values$config, FALSE)) {
    attr(object, "config") <- NULL # Reading the slot is then an error.
  }
  unlink(values$replaced, expand = FALSE) # This leaves directories alone.
  for (log in object@log) {
    dir.create(dirname(unlist(log)[[1]]), showWarnings = FALSE, recursive = TRUE)
  }
  object
})
