// Ranks the results of the site's search. The weights are Sphinx's defaults.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  // A setting's own entry comes before other headings, and before index entries, which score 100.
  score: ([page, heading, , , score]) =>
    page === "conf/serfd" && score >= 15 && / > [a-z0-9_]+$/.test(heading) ? score + 100 : score,
};
