// Ranks the results of the site's search. Sphinx gives a page the score of its best single word, so all pages with one
// of the words in a heading tie. Here a page gains from the heading that fits the whole query best, and the result
// leads to that heading.
var Scorer = {
  // Sphinx's own weights, with less for the names of the Python reference.
  objNameMatch: 11,
  objPartialMatch: 2,
  objPrio: {},
  objPrioDefault: 0,
  title: 15,
  partialTitle: 5,
  term: 5,
  partialTerm: 2,

  heading: 40,
  // Generated pages and internals contain nearly every word, so they count half.
  secondary: /^(CHANGELOG|CONTRIBUTING|docs\/internals\/|docs\/reference\/(cli|configuration|metrics)\.)|\.rst$/,
  // These count as the same word when a heading is chosen. The page must still contain the query's own words.
  synonyms: new Map([
    ["forgot", "lost"],
    ["loss", "lost"],
    ["golang", "go"],
    ["quorum", "majority"],
  ]),

  stems(text) {
    const stemmer = new Stemmer();
    const ignored = new Set(stopwords);
    const words = splitQuery(text.toLowerCase()).filter((word) => !ignored.has(word));
    return new Set(words.map((word) => stemmer.stemWord(Scorer.synonyms.get(word) ?? word)));
  },

  // The fit is 1 if the heading has exactly the query's words, and 0 if it has none of them.
  bestHeading(page) {
    const query = Scorer.stems(new URLSearchParams(location.search).get("q"));
    let best = { fit: 0 };
    for (const [text, places] of Object.entries(Search._index.alltitles)) {
      const place = places.find(([file]) => Search._index.docnames[file] === page);
      if (!place) continue;
      const words = Scorer.stems(text);
      const shared = [...query].filter((word) => words.has(word)).length;
      const fit = (2 * shared) / (query.size + words.size);
      if (fit > best.fit) best = { fit, text, anchor: place[1] };
    }
    return best;
  },

  score(result) {
    const [page, title, , , score, file, kind] = result;
    const weight = Scorer.secondary.test(file) ? 0.5 : 1;
    if (kind !== "text") return score * weight;
    const best = Scorer.bestHeading(page);
    if (best.anchor && best.fit >= 0.5) {
      result[1] = `${title} > ${best.text}`;
      result[2] = `#${best.anchor}`;
    }
    return (score + Scorer.heading * best.fit) * weight;
  },
};
