// Apply the stored theme before the first paint. This is not a module, because modules run after parsing.
try {
  document.documentElement.dataset.theme = localStorage.getItem("warrener.theme") ?? "system";
} catch {
  // The browser blocks storage, so the system's theme applies.
}
