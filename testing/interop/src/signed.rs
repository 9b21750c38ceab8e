//! Rows whose servers accept only signed requests.

use crate::matrix::{BrokerTopology, MatrixRow};
use crate::report::CheckResult;
use crate::row_runner::{replicas, run_scenarios};
use crate::server::Flavour;
use crate::test_env::TestEnv;
use crate::{RunContext, acl, ports};

/// Runs signing clients against servers that require signatures, including while a leader dies. RocketMQ 5 clients use
/// users, and RocketMQ 4 clients accounts.
pub(crate) fn run_row(
    run: &RunContext,
    row: &MatrixRow,
    env: &mut TestEnv<'_>,
    checks: &mut Vec<CheckResult>,
    mode: BrokerTopology,
) -> anyhow::Result<()> {
    let trireme = row.effective_flavour(&Flavour::Trireme, run.reference);
    let has_users = row.client.starts_with('5');
    env.start_namesrv_with(trireme.clone(), &acl::name_server_user_settings())?;
    let mut keys = if has_users { acl::user_settings() } else { acl::single_account_settings(env.path())? };
    // The row's own requests to brokers are not signed.
    keys.extend([
        ("authenticationWhitelist", "21,28".to_owned()),
        ("authorizationWhitelist", "21,28".to_owned()),
    ]);
    let administration = if has_users { "users" } else { "accounts" };
    let scenarios = match mode {
        BrokerTopology::Single => {
            let store = env.path().join("store");
            env.add(env.broker("broker", trireme, ports::allocate()?, &store, &keys))?;
            let basic = "sync,batch,push,push-orderly,lite-subscribe,retry-dlq,delay,admin-topics";
            vec![basic, administration, "restart-kill"]
        }
        BrokerTopology::Pair => {
            keys.push(("slaveReadEnable", "true".to_owned()));
            let (store, slave_store) = (env.path().join("store"), env.path().join("slave-store"));
            env.add(env.broker("broker", trireme.clone(), ports::allocate()?, &store, &keys))?;
            keys.extend([("brokerRole", "SLAVE".to_owned()), ("brokerId", "1".to_owned())]);
            env.add(env.broker("slave", trireme, ports::allocate()?, &slave_store, &keys))?;
            vec!["sync,push", "slave-serves"]
        }
        BrokerTopology::Group => {
            let mut servers = replicas(env, &trireme, None)?;
            for server in &mut servers {
                server.settings.set_all(&keys);
            }
            env.add_all(servers)?;
            let mut scenarios = vec!["sync,push,push-orderly,lite-subscribe,retry-dlq,admin-topics"];
            // `admin-every-replica` changes the password of all clients for a moment, so it runs alone.
            scenarios.extend(if has_users {
                &["admin-every-replica", "users-failover"][..]
            } else {
                &["accounts"]
            });
            scenarios.push("leader-kill");
            scenarios
        }
    };
    run_scenarios(run, row, env, checks, "s", &scenarios, &[("user", acl::ADMINISTRATOR.to_owned())])
}
