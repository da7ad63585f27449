// Marks each table that is wider than the page, as on a phone, so that style.css stacks its cells.
function stackWideTables() {
  for (const table of document.querySelectorAll(".table-wrapper > table")) {
    const wrapper = table.parentElement;
    table.classList.remove("stacked");
    if (wrapper.scrollWidth <= wrapper.clientWidth) continue;
    table.classList.add("stacked");
    const labels = [...table.querySelectorAll("th")].map((head) => head.textContent.trim());
    for (const cell of table.querySelectorAll("td")) {
      if (labels[cell.cellIndex]) cell.dataset.label = `${labels[cell.cellIndex]}:`;
    }
  }
}

addEventListener("DOMContentLoaded", stackWideTables);
addEventListener("resize", stackWideTables);
