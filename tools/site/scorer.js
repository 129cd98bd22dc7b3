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
  score: ([page, , , , score]) => {
    const isBackground = /^[A-Z]|^docs\/(reference\/api|older|decisions|protocols|lab)\//.test(page);
    return isBackground ? score / 2.5 : score;
  },
};
