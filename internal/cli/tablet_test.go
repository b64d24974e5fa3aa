package cli

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// A finding shared by a hundred tablets is printed once, at its first position, but counted a
// hundred times.
func TestDoctorGroupsIdenticalFindings(t *testing.T) {
	finding := func(scope, message string) *controlv1.Finding {
		return &controlv1.Finding{
			Severity: controlv1.Severity_SEVERITY_INFO.Enum(), Code: new("version_skew"), Scope: &scope,
			Message: &message, Hint: new("upgrade it"),
		}
	}
	res := &controlv1.RunDoctorResponse{Upgrade: &controlv1.Upgrade{}}
	var tablets []string
	for i := range 100 {
		tablets = append(tablets, fmt.Sprintf("zone1-%d", 100+i))
		res.Findings = append(res.Findings, finding(tablets[i], "the agent is old"))
		if i == 0 {
			res.Findings = append(res.Findings, finding("zone2-7", "the agent is older"))
		}
	}
	for _, code := range []string{"disk_low", "clock_skew"} {
		res.Upgrade.IncompleteAnalyses = append(res.Upgrade.IncompleteAnalyses,
			&controlv1.IncompleteAnalysis{Code: &code, Tablets: tablets, Facts: []string{"taken_at"}})
	}
	const some = "zone1-100, zone1-101, zone1-102, zone1-103, zone1-104, zone1-105, zone1-106, zone1-107 and 92 more"
	want := strings.Join([]string{
		"info     " + some + ": the agent is old", "         upgrade it",
		"info     zone2-7: the agent is older", "         upgrade it",
		"limited  disk_low, clock_skew: " + some + " do not report taken_at",
		"checked 0 shards and 0 tablets: 101 findings", "",
	}, "\n")
	var out bytes.Buffer
	a := &app{Out: &out}
	if err := a.printDoctorReport(res); err != nil || out.String() != want {
		t.Errorf("%v\n%s\nwant\n%s", err, out.String(), want)
	}
}
