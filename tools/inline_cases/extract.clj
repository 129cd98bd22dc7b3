; Prints the histories that test files of Elle or Jepsen pass to a checker, each with the verdict that the test expects.
; The tests run against stubs, so they need none of their dependencies. Every stub answers "valid": an assertion
; that fails therefore expects an invalid history.
(require '[clojure.walk :as walk] '[clojure.java.io :as io])

(def ^:dynamic *place* [])
(def last-call (atom nil))

(defn record [checker options history answer]
  (reset! last-call {:checker checker, :options options, :history history})
  answer)

(defn report [holds operands]
  (when-let [call (first (reset-vals! last-call nil))]
    (let [stated (first (filter #(and (map? %) (contains? % :valid?) (not (:stub (meta %)))) operands))]
      (prn (assoc call :place *place*, :valid (if stated (:valid? stated) (boolean holds)))))))

(defmacro is [form & _]
  (if (= '= (first form))
    `(let [operands# ~(vec (rest form))] (report (apply = (replace {{} nil} operands#)) operands#))
    `(report ~form [])))

(defn guarded [run] (try (run) (catch Throwable _ (prn {:place *place*, :skipped true}))))

(defmacro testing [title & body] `(binding [*place* (conj *place* ~title)] (guarded #(do ~@body))))

(defmacro deftest [title & body]
  (when-not (:perf (meta title))
    `(testing ~(str title) (reset! last-call nil) ~@body)))

(defn check
  ([history] (check {} history))
  ([options history] (record nil options history ^:stub {:valid? true}))
  ([checker _ history _] (when checker (record checker {} history ^:stub {:valid? true}))))

(defn cases-of [& anomalies] #(record nil {:consistency-models nil, :anomalies anomalies} % nil))

(def stubs
  (merge {'check check, 'checker-check check, 'h-op identity, 'h-strip-indices identity, 'slurp identity, 'file-seq list
          'h-history (fn [operations & _] (vec operations))
          'analysis (fn [history & _] (record :kafka {} history nil))
          'g1a-cases (cases-of :G1a), 'g1b-cases (cases-of :G1b), 'internal-cases (cases-of :internal :future-read)}
         (into {} (for [checker '[checker counter queue set set-full total-queue unique-ids]]
                    [checker (constantly (keyword checker))]))))

(defn without-alias [form]
  (if (and (qualified-symbol? form) (re-matches #"[a-z]+" (namespace form)))
    (symbol (str (namespace form) "-" (name form)))
    form))

(defn run [form]
  (let [form (walk/postwalk without-alias form)]
    (doseq [word (tree-seq coll? seq form)
            :when (and (simple-symbol? word) (not (.contains (name word) ".")) (not (resolve word)))]
      (intern *ns* word (constantly nil)))
    (guarded #(eval form))))

(doseq [path *command-line-args*]
  (binding [*ns* (create-ns (gensym)), *place* [(.getName (io/file path))], *default-data-reader-fn* (fn [_ value] value)]
    (refer 'clojure.core :exclude '[set slurp file-seq])
    (refer 'user :only '[is testing deftest])
    (doseq [[word value] stubs] (intern *ns* word value))
    (run! run (rest (read-string (str "[" (slurp path) "\n]"))))))
