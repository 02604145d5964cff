# Renders the R Markdown file in the first argument to the job's output. `profile.R` has already built `snakemake`.

local({
  script <- commandArgs(trailingOnly = TRUE)[[1]]
  require_software <- function(is_present, name, package) {
    if (!is_present) {
      stop(script, " needs ", name, "; install it, or add ", package, " to the task's conda", call. = FALSE)
    }
  }
  require_software(requireNamespace("rmarkdown", quietly = TRUE), "the R package rmarkdown", "r-rmarkdown")
  require_software(rmarkdown::pandoc_available(), "the program pandoc", "pandoc")

  job_dir <- getwd()
  script_path <- file.path(job_dir, script)
  declared <- names(rmarkdown::yaml_front_matter(script_path)$params)
  invisible(rmarkdown::render(
    script_path,
    output_file = file.path(job_dir, snakemake@output[[1]]),
    knit_root_dir = job_dir,
    # By default these files are beside the script, where jobs in the project would overwrite each other's.
    intermediates_dir = tempfile("render"),
    params = if ("rmd" %in% declared) list(rmd = script_path), # As under Snakemake.
    envir = globalenv(),
    quiet = TRUE
  ))
})
