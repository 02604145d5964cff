double <- function(number) 2 * number
