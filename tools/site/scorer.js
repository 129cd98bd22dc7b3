// Sphinx's default weights for the search. The manual comes before signatures, history and theory.
var Scorer = {
  objNameMatch: 11,
  objPartialMatch: 6,
  objPrio: { 0: 15, 1: 5, 2: -5 },
  objPrioDefault: 0,
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,
  score: ([page, title, anchor, , score]) => {
    // Sphinx weighs the title of a page no more than any of its headings.
    const query = new URLSearchParams(location.search).get("q").trim().toLowerCase();
    if (!anchor && title.toLowerCase().includes(query)) score += 10;
    const isBackground = /^[A-Z]|^docs\/(reference\/api|older|decisions|protocols|lab)\//.test(page);
    return isBackground ? score / 2.5 : score;
  },
};
