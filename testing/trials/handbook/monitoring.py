"""The console and Prometheus, with the files that `mqadmin initCluster` writes for them."""

from .checks import eventually, healthy
from .manual import Step, follow

SIGN_IN = r"""
api() { curl -sS --cacert cluster/application/ca.pem -b cookies -c cookies -w ' %{http_code}' "https://mq0:8088/api/$1" "${@:2}"; }
sign_in() { api sign-in -H 'x-mqconsole: 1' --json "{\"name\":\"operator\",\"password\":\"$1\"}"; }
sign_in wrong | grep ' 401$'
api users | grep ' 401$'
sign_in "$(sed -n 's/^operator=//p' cluster/secrets/passwords.properties)" | grep ' 200$'
"""
SERVES_OPERATOR = SIGN_IN + eventually("api users | grep 'example.* 200$'") + "! curl -f http://mq0:8088/"
QUERY = "promtool query instant http://127.0.0.1:9090"
RULES = "curl -fsS http://127.0.0.1:9090/api/v1/rules"
# Prometheus evaluates each group of rules once a minute. An alert is pending from the first evaluation that finds its condition.
ALL_EVALUATED = f"""{RULES} | jq -e "[.data.groups[].lastEvaluation] | min > \\"$scraped\\"" """
NO_ALERT = f"""
scraped=$(date +%FT%T.%N)
{eventually(ALL_EVALUATED)}
{RULES} | jq '[.data.groups[].rules[] | select(.health != "ok" or .state != "inactive")]' | tee alerts
grep -qxF [] alerts
"""


def monitoring(brokers: int, machines: int) -> list[Step]:
    """Needs a healthy cluster with so many replicas and machines."""
    return [
        healthy(),
        Step("the console needs HTTPS and the operator's password", "workstation", SERVES_OPERATOR),
        *follow("operate/alerts.md"),
        Step("all targets are scraped", "workstation", eventually(f"{QUERY} 'sum(up)' | grep '=> {brokers + machines} '")),
        Step("no alert is pending or fires", "workstation", NO_ALERT),
        Step("Prometheus stops", "workstation", "systemctl stop prometheus"),
    ]
