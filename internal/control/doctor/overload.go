package doctor

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// CheckOverload reports the overloaded servers, hot rows and blocked statements of the moment. They
// are warnings, because the gateways contain them.
func (f *Findings) CheckOverload(overload *controlv1.GetOverloadResponse) {
	for _, g := range overload.GetGateways().GetMissing() {
		f.Add(Info, "overload_unknown", g.GetName(),
			"it is unknown whether the gateway sheds statements: "+g.GetReason(),
			"check that it runs this release, and that control nodes can reach its --http address")
	}
	for _, p := range overload.GetProblems() {
		if p.GetEnded() {
			continue
		}
		var hints []string
		for _, r := range p.GetRemedies() {
			hints = append(hints, r.GetPurpose()+": "+r.GetCommand())
		}
		for _, scope := range p.GetScopes() {
			f.Add(Warning, p.GetCode(), scope, strings.ReplaceAll(p.GetMessage(), "\n", " "),
				strings.Join(hints, "; "))
		}
	}
}
