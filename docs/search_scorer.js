// Sphinx gives the same score to every page that has a search word in any of its headings, and
// lists ties alphabetically. This breaks the ties; see html_search_scorer in Sphinx's documentation.
var Scorer = {
  title: 15,
  partialTitle: 7,
  term: 5,
  partialTerm: 2,

  score([page, title, , , score]) {
    const words = (new URLSearchParams(location.search).get("q") || "").toLowerCase().split(/\s+/);
    const pageTitle = title.split(" > ")[0].toLowerCase();
    const isTheTopic = words.every((word) => pageTitle.includes(word));
    const isFaq = page.endsWith("/faq");
    // Indonesian pages contain English terms, but an Indonesian query matches only them.
    const isIndonesian = page.startsWith("docs/id/") || page.endsWith(".id");
    return score + 4 * isTheTopic + isFaq - 2 * isIndonesian;
  },
};
