package guides

import (
	"database/sql"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

const (
	tutorial = "getting-started.md"
	// introduction selects the text between a page's title and its first section.
	introduction = ""
)

// block is a fenced block of a page.
type block struct{ language, text string }

// blockPattern leaves out the blocks that show output.
var blockPattern = regexp.MustCompile("(?ms)^```(sh|sql|yaml)\n(.*?)^```$")

// blocksOf returns the blocks under a second-level heading of a page in docs. There must be some.
func blocksOf(t *testing.T, page, heading string) (blocks []block) {
	t.Helper()
	content, err := os.ReadFile("../../../docs/" + page)
	must(t, err)
	text := string(content)
	if heading != introduction {
		_, text, _ = strings.Cut(text, "\n## "+heading+"\n")
	}
	text, _, _ = strings.Cut(text, "\n## ")
	for _, m := range blockPattern.FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, block{language: m[1], text: m[2]})
	}
	if len(blocks) == 0 {
		t.Fatalf("%s has no commands under the heading %q", page, heading)
	}
	return blocks
}

// reader is a user of the manual, with a local cluster in the working directory.
type reader struct {
	*cluster.Cluster
	t *testing.T
	// workDir contains the cluster's directory, and binDir contains the command `pelorus`.
	workDir, binDir string
}

// startReader starts a cluster on MySQL, and creates the tables of the tutorial.
func startReader(t *testing.T, o cluster.Options) *reader {
	r := &reader{t: t, workDir: servers.TempDir(t), binDir: t.TempDir()}
	o.Flavor = servers.MySQL
	o.Dir = filepath.Join(r.workDir, "pelorus-data")
	r.Cluster = cluster.Start(t, o)
	must(t, os.Symlink(r.Bin, filepath.Join(r.binDir, "pelorus")))
	for _, b := range blocksOf(t, tutorial, "Install an application") {
		if b.language == "sql" { // the shell block opens an interactive client
			r.run(b)
		}
	}
	return r
}

// sub returns a copy of r whose failures end a subtest.
func (r *reader) sub(t *testing.T) *reader {
	return &reader{Cluster: r.For(t), t: t, workDir: r.workDir, binDir: r.binDir}
}

// follow runs all blocks of a section, and returns their output. ownValues are pairs of an example
// and its replacement, for the values that the guide tells its reader to supply.
func (r *reader) follow(page, heading string, ownValues ...string) (out string) {
	r.t.Helper()
	for _, b := range blocksOf(r.t, page, heading) {
		b.text = strings.NewReplacer(ownValues...).Replace(b.text)
		out += r.run(b)
	}
	return out
}

// run gives a block to the shell or to the SQL client. A YAML block is an edit of the cluster file.
func (r *reader) run(b block) string {
	r.t.Helper()
	if b.language == "yaml" {
		r.editClusterFile(b.text)
		return ""
	}
	cmd := r.Command(r.t.Context(), "sql", "--database", "commerce")
	cmd.Stdin = strings.NewReader(b.text)
	if b.language == "sh" {
		env := append(cmd.Env, "PATH="+r.binDir+string(os.PathListSeparator)+os.Getenv("PATH"))
		cmd = exec.CommandContext(r.t.Context(), "bash", "-euo", "pipefail", "-c", b.text)
		cmd.Env = env
	}
	cmd.Dir = r.workDir
	out, err := cmd.CombinedOutput()
	r.t.Logf("\n%s\n%s", b.text, out)
	if err != nil {
		r.t.Fatalf("the block above has failed: %v", err)
	}
	return string(out)
}

// clusterFile is a cluster file, or the part of one that a guide shows.
type clusterFile struct {
	Keyspaces []map[string]any `yaml:"keyspaces"`
	Others    map[string]any   `yaml:",inline"`
}

// editClusterFile sets the keys of excerpt in cluster.yaml, which an earlier step must have created
// with the keyspaces that excerpt names.
func (r *reader) editClusterFile(excerpt string) {
	r.t.Helper()
	text, err := os.ReadFile(filepath.Join(r.workDir, "cluster.yaml"))
	must(r.t, err)
	r.t.Logf("cluster.yaml:\n%s\ngets:\n%s", text, excerpt)
	file := clusterFile{Others: map[string]any{}}
	must(r.t, yaml.Unmarshal(text, &file))
	var edit clusterFile
	must(r.t, yaml.Unmarshal([]byte(excerpt), &edit))
	maps.Copy(file.Others, edit.Others)
	for _, keyspace := range edit.Keyspaces {
		i := slices.IndexFunc(file.Keyspaces, func(k map[string]any) bool { return k["name"] == keyspace["name"] })
		if i < 0 {
			r.t.Fatalf("cluster.yaml has no keyspace %s", keyspace["name"])
		}
		maps.Copy(file.Keyspaces[i], keyspace)
	}
	text, err = yaml.Marshal(file)
	must(r.t, err)
	r.writeFile("cluster.yaml", text)
}

func (r *reader) writeFile(name string, content []byte) {
	r.t.Helper()
	must(r.t, os.WriteFile(filepath.Join(r.workDir, name), content, 0o600))
}

// column returns the values of a query with one column.
func column(t *testing.T, db *sql.DB, query string) (values []string) {
	t.Helper()
	rows, err := db.QueryContext(t.Context(), query)
	must(t, err)
	defer rows.Close()
	for rows.Next() {
		var value string
		must(t, rows.Scan(&value))
		values = append(values, value)
	}
	must(t, rows.Err())
	return values
}

func wantColumn(t *testing.T, db *sql.DB, query string, want ...string) {
	t.Helper()
	if got := column(t, db, query); !slices.Equal(got, want) {
		t.Errorf("%s: got %q, want %q", query, got, want)
	}
}

func execute(t *testing.T, db *sql.DB, statements ...string) {
	t.Helper()
	for _, statement := range statements {
		if _, err := db.ExecContext(t.Context(), statement); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
