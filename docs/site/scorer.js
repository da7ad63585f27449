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

  score: ([page, heading, , , score]) => {
    // The manual comes first. After it come the specification, the pages for contributors, and the changelog.
    if (page === "CHANGELOG") return score - 400;
    if (/^(docs\/(spec|internals)\/|tests\/|bench\/|scripts\/|ARCHITECTURE$|CONTRIBUTING$)/.test(page)) return score - 200;
    // A setting's own entry comes before other headings, and before index entries, which score 100.
    const isSetting = page === "conf/serfd" && score >= 15 && / > [a-z0-9_]+$/.test(heading);
    return isSetting ? score + 100 : score;
  },
};
