package insight

import (
	"fmt"
	"os/exec"
	"strings"
	"testing"
	"time"
	"unicode"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/gatewayv1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

// flowText returns a FlowQueue. workload is "DIGEST USER DATABASE".
func flowText(workload string, cost time.Duration, counts string) string {
	w := strings.Fields(workload)
	return fmt.Sprintf("flows {workload {digest: %q user: %q database: %q} cost {seconds: %d nanos: %d} %s}",
		w[0], w[1], w[2], cost/time.Second, cost%time.Second, counts)
}

func sheddingText(tablet string, secondsAgo int, flows ...string) string {
	return fmt.Sprintf(`servers {keyspace: "k" tablet: %q shed: 100 waiting: 3 since_shed {seconds: %d} %s}`,
		tablet, secondsAgo, strings.Join(flows, " "))
}

func mergeTexts(t *testing.T, keyspace string, gateways ...string) *controlv1.GetOverloadResponse {
	var responses []*gatewayv1.GetQueuesResponse
	for _, text := range gateways {
		responses = append(responses, parseText(t, new(gatewayv1.GetQueuesResponse), text))
	}
	return mergeQueues(responses, keyspace, time.Unix(0, 0))
}

func TestOverloadProblems(t *testing.T) {
	const shed = "shed: 100 since_shed {}"
	slow := func(workload string) string { return flowText(workload, time.Second, shed) }
	quick := flowText("point web shop", time.Millisecond, "shed: 5000 since_shed {}")
	block := func(crash string) string {
		return `crash_blocks {rejected: 2 rule {name: "c" digest: "bad" user: "web" expires_at {seconds: 90}
			crash {crashes: 2 servers: "db:1" ` + crash + `}}}`
	}
	for name, c := range map[string]struct {
		gateways  []string
		want      string // in the only problem
		setsARule bool
	}{
		"a scatter through two gateways": {[]string{
			sheddingText("a", 0, slow("scan web shop")) + sheddingText("b", 0, slow("scan web shop")),
			sheddingText("a", 60, slow("scan web shop")),
		}, "[a b] the servers are overloaded.\nThe gateways have shed 300 statements " +
			"(a scatter counts on each server) with error PLR1315, and 9 ", true},
		"the victim is shed more often": {
			[]string{sheddingText("a", 0, quick, slow("scan web shop"))},
			"from statement scan of user web in database shop.", true,
		},
		"the cause runs on a gateway without a queue": {[]string{
			sheddingText("a", 0, quick),
			`servers {keyspace: "k" tablet: "a" ` + flowText("scan bi shop", time.Minute, "running: 30") + "}",
		}, "from statement scan of user bi", true},
		"a flood beside one long report": {
			[]string{sheddingText("a", 0, flowText("scan bi shop", time.Hour, "running: 1"), quick)},
			"from statement point", false,
		},
		"batch work that yields": {
			[]string{sheddingText("a", 0, flowText("job bi shop", time.Second, "batch: true "+shed), quick)},
			"from statement point", false,
		},
		"an earlier flood": {[]string{
			sheddingText("a", 0, flowText("old bi shop", time.Second, "shed: 900 since_shed {seconds: 99}"), quick),
		}, "from statement point", false},
		"one digest in many databases": {
			[]string{sheddingText("a", 0, slow("scan web x"), slow("scan web y"), slow("scan web z"))},
			"from statement scan of user web.", true,
		},
		"many digests of one tenant": {
			[]string{sheddingText("a", 0, slow("p web x"), slow("q web x"), slow("r web x"))},
			"from several statements of user web in database x.", false,
		},
		"nothing stands out": {
			[]string{sheddingText("a", 0, slow("p u x"), slow("q v y"), slow("r w z"))}, "from many different", false,
		},
		"an overload that has ended": {[]string{sheddingText("a", 40,
			flowText("scan bi shop", time.Second, "shed: 5 since_shed {seconds: 40}"),
			flowText("later web shop", time.Second, "running: 50"),
		)}, "40s ago, after the gateways had shed 100 statements.\nMost of the load came from statement scan", false},
		"a hot row": {[]string{
			`hot_rows {table: "d.t" waiting: 3 longest_wait {seconds: 4} workload {digest: "u"}}`,
			`hot_rows {table: "d.burst" waiting: 9}`,
			`hot_rows {table: "d.t" waiting: 2 failed: 1 workload {digest: "u"}} servers {tablet: "queue" waiting: 7}`,
		}, "5 statements are waiting for a hot row, and 1 has failed.\n" +
			"The oldest is statement u, which has waited 4s", false},
		"a blocked digest": {
			[]string{block(""), block("")},
			"another 1m30s, because it was running at 2 server crashes.\n" +
				"The crashes were on db:1, and the gateways have since rejected it 4 times", true,
		},
		"blocked values": {[]string{block("one_statement: true")}, "one set of values for statement bad", false},
	} {
		problems := mergeTexts(t, "", c.gateways...).GetProblems()
		if len(problems) != 1 {
			t.Errorf("%s: %v", name, problems)
			continue
		}
		p := problems[0]
		got := fmt.Sprintf("%v %s %v", p.GetScopes(), p.GetMessage(), p.GetRemedies())
		if !strings.Contains(got, c.want) || strings.Contains(got, "rule set") != c.setsARule {
			t.Errorf("%s: %s", name, got)
		}
	}
}

func TestOverloadOfOneKeyspace(t *testing.T) {
	report := sheddingText("a", 0) + `hot_rows {keyspace: "k" failed: 1}`
	if got := mergeTexts(t, "k", report); len(got.GetProblems()) != 2 {
		t.Errorf("its own keyspace: %v", got)
	}
	if got := mergeTexts(t, "other", report); proto.Size(got) > 0 {
		t.Errorf("another keyspace: %v", got)
	}
}

func TestNamesSurviveAShell(t *testing.T) {
	rng := testenv.Rand(t)
	pieces := strings.Split("a,-,.,é, ,',\",\\,`echo x`,$(echo x),$HOME,;,*,!,%s,#,\x1b[2J,\nb,\u202e", ",")
	var script, want strings.Builder
	for range 300 {
		name := ""
		for range 1 + rng.IntN(5) {
			name += pieces[rng.IntN(len(pieces))]
		}
		quoted := option("user", name)
		if strings.ContainsFunc(quoted+displayName(name), func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Errorf("%q reaches the terminal as %q and %q", name, quoted, displayName(name))
		}
		// With this separator, both forms of a flag give the same output.
		script.WriteString("printf %s=" + quoted + "\n")
		want.WriteString("--user=" + name + "=")
	}
	got, err := exec.CommandContext(t.Context(), "sh", "-c", script.String()).CombinedOutput()
	if err != nil || string(got) != want.String() {
		t.Errorf("got %q, %v\nwant %q", got, err, &want)
	}
}
