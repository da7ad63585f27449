// Leads from an old address to the new one. conf.py passes this page's part of moved.toml.
{
  const moved = new Map(Object.entries(JSON.parse(document.currentScript.dataset.moved)));
  const heading = location.hash.slice(1);
  if (moved.has(heading)) location.replace(moved.get(heading));
  else if (moved.has("")) location.replace(moved.get("").split("#")[0] + location.hash);
}
