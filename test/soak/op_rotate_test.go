package soak

import (
	"fmt"
	"path/filepath"
	"time"
)

// RotatePasswords replaces the passwords of Pelorus' own accounts on the servers.
func (operations) RotatePasswords() operation {
	return operation{lane: "tablets", run: func(s *soak) {
		s.run("security credentials rotate", filepath.Join(s.Dir, "credentials.yaml"))
	}}
}

// RotateCertificates replaces all certificates, and sometimes the CA.
func (operations) RotateCertificates() operation {
	return operation{lane: "tablets", run: func(s *soak) {
		// stepDelay is the wait that the guide asks for after each step.
		const stepDelay = 30 * time.Second
		rotate := fmt.Sprintf("security certs rotate --ca-dir %s %s", filepath.Join(s.Dir, "security", "ca"),
			s.Access().Certs)
		if s.rng.IntN(2) == 0 {
			s.run(rotate)
			return
		}
		for _, step := range []string{"add", "switch", "retire"} {
			s.logf("CA step %s", step)
			s.run(rotate + " --ca " + step)
			s.sleep(stepDelay)
		}
	}}
}
