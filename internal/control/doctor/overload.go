package doctor

import (
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
)

// CheckOverload reports the overloaded servers, hot rows and blocked statements of the moment. They
// are warnings, because the gateways contain them.
func (f *Findings) CheckOverload(problems []*controlv1.OverloadProblem) {
	for _, p := range problems {
		if p.GetEnded() {
			continue
		}
		var hints []string
		for _, r := range p.GetRemedies() {
			hints = append(hints, r.GetPurpose()+": "+r.GetCommand())
		}
		for _, scope := range p.GetScopes() {
			f.Add(Warning, p.GetCode(), scope, p.GetMessage(), strings.Join(hints, "; "))
		}
	}
}
