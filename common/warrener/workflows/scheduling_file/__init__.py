"""The scheduling file: the classes, rules, shares and quotas of a deployment, as admins write them."""
